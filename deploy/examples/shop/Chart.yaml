apiVersion: v2
name: shop
description: Web servers behind a load balancer, and a database that counts their visits on a volume
version: 1.0.0
