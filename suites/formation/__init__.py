"""DB-FORM: the database nodes form one cluster whose quorum tolerates the loss of any region."""
