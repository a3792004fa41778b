"""Keys and values as Arrow arrays. `decoding.py` gives each record to the reader of its format."""
