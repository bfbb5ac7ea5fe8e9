"""The features and the model that score payments."""
