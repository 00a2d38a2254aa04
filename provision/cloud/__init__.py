"""AWS and Azure API clients, and the conversion of their responses to VPC facts."""
