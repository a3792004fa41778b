"""Starts and stops a storage engine: `local.py` for a single broker, and `cluster.py` for a broker of a cluster."""
