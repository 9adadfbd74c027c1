"""What the federation knows of its regions: their stored records and their observed state."""
