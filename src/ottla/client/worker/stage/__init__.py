"""What `Consumer.transform` adds to `process`: the outputs of handlers, and the transactions that commit them."""
