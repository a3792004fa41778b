"""The producer: batching, sending, retries and idempotence."""
