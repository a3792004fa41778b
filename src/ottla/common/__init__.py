"""What both sides of a connection need: Kafka's protocol, records, settings, security, schemas and system calls.

Code belongs here if the client and the server use it, or if it depends on neither. It imports none of the other five
folders. This file imports nothing, so that a short command loads only the modules that it uses.
"""
