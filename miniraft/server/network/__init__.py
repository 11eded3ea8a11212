"""Sockets, listeners, connections and name lookups, for clients and peers alike."""
