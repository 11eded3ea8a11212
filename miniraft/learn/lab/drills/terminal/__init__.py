"""Stand-ins for crictl, systemctl and the like, so that the learner's shell feels like a kubeadm node's."""
