"""Options, input, output and signal handling that commands share."""
