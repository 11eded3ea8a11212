"""What a member writes to the log of its process."""
