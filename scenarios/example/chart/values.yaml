image: registry.example.org/shop:1.0
nodePort: 30081
