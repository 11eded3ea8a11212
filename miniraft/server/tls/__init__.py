"""TLS for client and peer connections: contexts, and further checks of certificates.

Allowed names are checked differently on the peer port. Unlike etcd's, the peer port completes the handshake
and then refuses the calls. The one call that it still answers, `Prove`, only shows the caller which member it
has reached.

A port that requires certificates issues no session tickets, and resumes no session whose certificates have
expired.
"""
