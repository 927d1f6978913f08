"""The API of etcd on the client port, and the server below it."""
