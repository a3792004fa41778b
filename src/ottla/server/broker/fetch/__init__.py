"""Fetch processing and fetch sessions."""
