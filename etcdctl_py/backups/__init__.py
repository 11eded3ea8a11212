"""The parts of `etcdctl-py backup`: which backups are kept, and the places that keep them."""
