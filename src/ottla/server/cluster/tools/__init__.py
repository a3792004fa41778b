"""Operations that use the database and the store directly: health, consistency check, import and export."""
