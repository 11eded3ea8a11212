"""From flags and a data directory to a member that is ready for clients."""
