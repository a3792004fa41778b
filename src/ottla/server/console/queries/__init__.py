"""Reads from the cluster that pages need. Nothing here knows HTTP, joins a group or commits."""
