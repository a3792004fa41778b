"""The source of `ShareConsumer.process`: the locks of a share group, and the acknowledgement of their jobs."""
