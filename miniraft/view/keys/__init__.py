"""What the page's view "Keys" shows. It only reads, through etcd's API; `web/key_routes.py` serves it."""
