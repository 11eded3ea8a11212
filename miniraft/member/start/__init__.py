"""The start of a member: its first state, its state after a restart, and when it may serve clients."""
