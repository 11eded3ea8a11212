"""Users, roles, permissions and authentication tokens.

If a user's password is set to the same value again, the user's watches and JWTs stay valid, and only simple
tokens end. However, it counts as a change if the old password was set under etcd, under 0.12.0 or an earlier
release, or with another `--bcrypt-cost`.
"""
