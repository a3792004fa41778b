"""What the commands and the console do, on top of the client: managing, loading, searching, querying and mirroring.

Code belongs here if a tool needs it and an application's client does not. It raises errors and reports through
callbacks, and leaves options, printing and exit codes to `cli/`. This file imports nothing, so that a short command
loads only its own tool.
"""
