"""The way to the brokers: connections, their pool, cached metadata, and the time limits and retries of a request."""
