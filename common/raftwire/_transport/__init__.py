"""The clients' connections: sockets, TLS, choosing a node, retries and deadlines."""
