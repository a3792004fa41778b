"""The server side of Kafka's wire protocol."""
