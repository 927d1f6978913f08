"""The API of etcd 3 on the client port, translated to requests of the service layer."""
