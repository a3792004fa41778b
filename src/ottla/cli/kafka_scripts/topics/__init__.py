"""`ottla kafka-topics`: the flags, output and exit codes of Kafka's `kafka-topics.sh`, for existing scripts."""
