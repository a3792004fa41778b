"""Wire protocol servers. Each one decodes requests, calls `Broker` and encodes the responses."""
