"""SQL on topics. `sql.py` runs a query, and the other modules find what to warn of."""
