module ottla.example/lesson

go 1.27.0
