"""The source of `Consumer.process`: the partitions of one consumer, and the commit of their offsets."""
