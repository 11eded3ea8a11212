"""What keeps a member's data small and intact, and the entries that a member proposes by itself."""
