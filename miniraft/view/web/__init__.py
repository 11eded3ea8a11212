"""Serves the model to the web UI."""
