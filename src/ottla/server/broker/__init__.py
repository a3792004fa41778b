"""The broker's state and decisions, independent of API versions, message classes and sockets."""
