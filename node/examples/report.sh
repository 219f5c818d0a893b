#!/bin/sh
# Prints the sum of two numbers. Shipped by pipeline.toml.
echo "total: $(($1 + $2))"
