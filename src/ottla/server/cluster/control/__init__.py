"""The control plane: shared metadata, leases, failover and calls between brokers. No controller is elected."""
