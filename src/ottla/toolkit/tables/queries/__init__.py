"""SQL on topics. `sql.py` runs a query, and the other modules find the mistakes at which it stops."""
