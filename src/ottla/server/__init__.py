"""All that runs in a broker or listens on a port. Start reading at `server.py`, which builds a running broker.

`dialects/` decodes requests, `broker/` decides, and `storage/` or `cluster/` stores, behind `storage_interface.py`.
The console and the schema registry are here too, although they reach the broker as ordinary clients.
This file imports nothing, so that a tool which reads one file format does not load the broker.
"""
