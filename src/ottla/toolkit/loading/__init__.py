"""Loads files into a topic, for `ottla produce`.

`reading.py` turns the input into records, `values.py` and `encoding.py` give them their keys and values, and
`sending.py` checks and sends them.
"""
