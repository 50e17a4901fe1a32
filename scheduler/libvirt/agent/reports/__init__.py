"""What the host tells the controller about itself and its domains."""
