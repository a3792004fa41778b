"""What the console and the schema registry share: the HTTP server, its access rules, and running beside a broker.

A broker serves each from a child process, so that they share neither its GIL nor its heap. `supervisor` runs in the
broker, `worker` in the child, and `link` connects them.
"""
