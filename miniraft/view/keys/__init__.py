"""The data of the web UI's key browser ("Keys"), read through etcd's API. `web/key_routes.py` serves it."""
