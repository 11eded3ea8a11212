"""Sells one item under a lock, and protects the write against losing that lock.

    python distributed_locks.py ITEM

It uses the cluster that the ETCDCTL_* variables name, and lowers the number in the key stock/ITEM by one.
"""

import sys

from miniraft.client import Client, put


def sell(client: Client, item: str) -> bool:
    """Sells one item; returns False if it is sold out."""
    with client.lock(f"locks/{item}") as lock:
        stock = client.get(f"stock/{item}")
        left = int(stock.text) if stock else 0
        if left == 0:
            return False
        if not client.transaction(if_=[lock.held], then=[put(f"stock/{item}", str(left - 1))]):
            raise RuntimeError("the lock was lost before the sale")
        return True


if __name__ == "__main__":
    with Client.from_env() as client:
        print("sold" if sell(client, sys.argv[1]) else "sold out")
