"""Brokers that share PostgreSQL and an object store. Only this package imports asyncpg and obstore."""
