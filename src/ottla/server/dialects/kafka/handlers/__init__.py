"""One module per API: each maps a decoded request to calls on `Broker`, and their result to a response."""
