"""What makes the learner's terminal answer like a kubeadm node's, without root and without a container."""
