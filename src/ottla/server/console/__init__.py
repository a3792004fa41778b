"""The web console: server-rendered pages on top of `ottla.client`. Start reading at `app`."""
