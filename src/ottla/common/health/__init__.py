"""How trouble is noticed: current problems, work that hangs or fails, a replaced installation and consumer lag."""
