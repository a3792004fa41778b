"""The benchmark of three brokers on PostgreSQL and SeaweedFS; see `__main__`."""
