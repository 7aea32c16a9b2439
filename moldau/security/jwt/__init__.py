"""JSON Web Tokens for OAUTHBEARER: claims, signatures and key refresh."""
