"""Key stores, TLS contexts and certificate principals."""
