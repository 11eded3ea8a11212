"""Compares miniraft with etcd on slow links between the members."""
