"""`ottla mirror`: copies another cluster into Ottla with identical offsets. It is a client of both clusters."""
