module chains

go 1.27.0
