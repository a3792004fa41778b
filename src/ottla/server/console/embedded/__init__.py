"""The child processes of `ottla serve --http`.

`worker` owns the port and answers probes and scrapes. Through `relay`, it passes all other requests to `pages`, a
process of its own. A thread would not do, because parsing one large record holds the GIL for seconds.
"""
