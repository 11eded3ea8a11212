"""What keeps a member's data small and sound, and the entries that a member proposes by itself."""
