"""Share group membership and offset administration (KIP-932). Record delivery is in `broker.share`."""
