"""Where the model gets its input: running members, reached as a client reaches them."""
