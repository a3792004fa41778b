"""Simulated applications. They send Kafka requests and report what they observe to the model."""
