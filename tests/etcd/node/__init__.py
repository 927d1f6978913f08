"""etcd's client for Node.js, etcd3, against real nodes."""
