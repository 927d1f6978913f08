"""The admin socket: who connects, what may be asked, and the answers."""
