"""The replicas on this broker: leaders, followers, the ISR, the high watermark and delayed requests."""
