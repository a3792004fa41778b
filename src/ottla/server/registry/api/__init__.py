"""The REST API's handlers, one module per resource."""
