"""The messages of etcd's API. The code is generated: ``make proto``."""
