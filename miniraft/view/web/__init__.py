"""Serves the model to the page in a browser."""
