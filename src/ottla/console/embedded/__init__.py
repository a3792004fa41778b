"""The HTTP port of `ottla serve --http`.

A child process serves it, so that pages share neither the GIL nor a heap with the broker. `supervisor` runs in the
broker, `worker` in the child, and `link` connects them.
"""
