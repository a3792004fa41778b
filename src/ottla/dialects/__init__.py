"""Wire protocol servers. Each dialect decodes requests, calls `Broker` and encodes the responses."""
