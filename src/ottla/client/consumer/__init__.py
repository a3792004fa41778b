"""The consumer: subscriptions, positions and fetching."""
