"""`TableView`: `view.py` has its interface, `follower.py` keeps it up to date, and `table.py` holds its values."""
