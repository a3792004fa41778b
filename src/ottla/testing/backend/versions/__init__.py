"""Makes a test broker offer the API versions of an older Kafka."""
