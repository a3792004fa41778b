"""TLS and SASL, shared by the broker and the client. Imported only when security is configured."""
