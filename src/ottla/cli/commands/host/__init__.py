"""`ottla host`: set up or restore a Debian host on which `contrib/install` has installed the service.

Each command checks its input, lists the files that it needs, and writes them only if none would replace the operator's
work. A file that already has the right content counts as written, so an interrupted command can be repeated.
"""
