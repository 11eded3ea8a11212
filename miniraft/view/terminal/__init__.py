"""Shows the model in a terminal, as a live screen or as lines."""
