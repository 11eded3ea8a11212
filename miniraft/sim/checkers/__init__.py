"""Checks of Raft and of every answer, against models that share no code with the members."""
