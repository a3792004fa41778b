"""The child process that serves the HTTP port of `ottla serve --http`."""
