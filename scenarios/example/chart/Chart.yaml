apiVersion: v2
name: shop
description: A web server behind a NodePort Service
version: 0.1.0
