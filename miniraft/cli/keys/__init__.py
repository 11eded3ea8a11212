"""Choosing keys on a command line, and showing their values, including Kubernetes objects."""
