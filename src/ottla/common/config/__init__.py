"""Settings: tables of Kafka's config keys, and their parsing, validation and description."""
