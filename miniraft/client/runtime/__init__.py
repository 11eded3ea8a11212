"""How one implementation serves threads and asyncio: waiting, timeouts and background work."""
