"""The `ottla` command. `serve` runs a broker; the others read files or work with any Kafka-compatible cluster."""
