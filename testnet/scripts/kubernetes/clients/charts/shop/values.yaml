# A change replaces the pods of both workloads.
edition: first
host: shop.test
