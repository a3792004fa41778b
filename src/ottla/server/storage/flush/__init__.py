"""Group commit: one fsync makes all earlier appends to a log durable."""
